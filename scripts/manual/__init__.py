"""The check of the manual. A package, so that its module names do not clash with those of other scripts."""
