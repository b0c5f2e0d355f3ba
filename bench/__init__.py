"""Benchmarks that use holdfast from outside.

Run one in the repository's top folder: python3 -m bench.peers --help
"""
