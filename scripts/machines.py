"""Keeps `machines.bucket` importable for programs that have this folder on their path. It is in tests/checks."""

import sys
from pathlib import Path

_REPOSITORY = Path(__file__).resolve().parents[1]
sys.path.append(str(_REPOSITORY))
__path__ = [str(_REPOSITORY / "tests/checks/machines")]
