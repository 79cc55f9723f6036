"""The runner of tests/sql/*.sql, which compares each kind of table with plain PostgreSQL. tests/README.md describes the files."""
