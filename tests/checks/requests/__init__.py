"""Generated definitions and requests for measures, beside a computation in DuckDB. `check` runs them."""
