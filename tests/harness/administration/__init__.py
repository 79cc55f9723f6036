"""Random administration of a table on a cluster, compared with a plain twin on a server without Orochi."""
