"""A seller's dashboard over a long history of order lines, beside the same figures from plain tables."""
