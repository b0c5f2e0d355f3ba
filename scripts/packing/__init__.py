"""Modules of scripts/package, scripts/check-package and scripts/check-examples."""
