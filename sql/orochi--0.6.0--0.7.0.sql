\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit
