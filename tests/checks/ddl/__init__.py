"""Random migrations of captured tables."""
