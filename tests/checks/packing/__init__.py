"""What the checks of packages and examples share."""
