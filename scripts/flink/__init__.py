"""The parts of scripts/bench-flink."""
