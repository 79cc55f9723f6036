"""Build times, and the overhead on plain PostgreSQL."""
