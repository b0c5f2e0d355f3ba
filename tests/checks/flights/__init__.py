"""Real flights, with answers that DuckDB confirms."""
