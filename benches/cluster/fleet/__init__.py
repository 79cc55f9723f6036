"""The Django application of docs/guides/growing.md."""
