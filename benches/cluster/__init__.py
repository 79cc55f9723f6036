"""Sharding, failover and rebalancing."""
