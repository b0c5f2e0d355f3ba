"""Dashboards against independent arithmetic, databases and a browser."""
