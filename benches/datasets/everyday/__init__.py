"""Data and queries of the everyday SQL benchmark."""
