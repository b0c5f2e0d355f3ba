"""holdfast beside Flink."""
