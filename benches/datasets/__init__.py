"""Generated and public data sets, with their queries."""
