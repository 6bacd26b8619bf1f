"""Makes `import lib` in this folder import the package scripts/lib, which replaces this module."""
import importlib
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
del sys.modules["lib"]
importlib.import_module("lib")
