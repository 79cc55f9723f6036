"""Runs queries on several engines and compares their results."""
