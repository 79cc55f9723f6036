-- Run by ALTER EXTENSION orochi UPDATE. The resulting catalog equals that of CREATE EXTENSION.
-- Version 0.3.0 changes only the library.

\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit
