"""Three machines and a bucket."""
