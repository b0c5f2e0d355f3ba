"""SQL against independent engines."""
