"""Capture from real databases and connectors."""
