"""Hypertables, continuous aggregates and tiering."""
