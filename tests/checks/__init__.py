"""Checks that use holdfast from outside, and what they share with the benchmarks.

Run one in the repository's top folder: python3 -m tests.checks.damage --help
"""
