"""The Django application of docs/growing.md."""
