"""What PostgreSQL can do to a reader of its log."""
