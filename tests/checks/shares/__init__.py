"""One merchant sends the costliest requests that can be found, and another must not notice."""
