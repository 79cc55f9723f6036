"""Deploys and operates highly available Orochi clusters."""
