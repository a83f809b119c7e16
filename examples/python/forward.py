"""A build backend (PEP 517) that builds the package in node-core/client/python.

A symbolic link to that folder would not do: zip archives and most checkouts on Windows have no links.
"""

import importlib
import os
import pathlib
from typing import Any

# Flit builds the project in the current folder.
os.chdir(pathlib.Path(__file__).resolve().parents[2] / "node-core/client/python")


def __getattr__(hook: str) -> Any:
    return getattr(importlib.import_module("flit_core.buildapi"), hook)
