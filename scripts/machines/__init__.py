"""Three machines and a bucket, for machine-loss and bench-bucket."""
