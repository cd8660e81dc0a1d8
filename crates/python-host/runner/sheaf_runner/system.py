"""Handlers that set up and describe a subprocess."""

from __future__ import annotations

import importlib
import os
import platform
import re
import sys

from .protocol import Reply, Request


def start(request: Request) -> Reply:
    """Imports the handler that the argument names, so that this does not count toward its timeout, and adds the code.

    The code comes second, so that a user's module cannot replace one that the handler imports.
    """
    importlib.import_module(f".{request.arguments.partition('.')[0]}", __package__)
    if request.code:
        sys.path.insert(0, str(request.code))
        os.chdir(request.code)
    return Reply()


def describe(request: Request) -> Reply:
    """Returns the versions of Python and of the installed packages, and the instruction set."""
    from importlib import metadata

    packages = {
        "python": platform.python_version(),
        "instruction_set": f"{platform.machine()} {os.environ.get('ATEN_CPU_CAPABILITY', 'native')}",
    }
    for distribution in metadata.distributions():
        fields = distribution.metadata
        if "Name" in fields and "Version" in fields:
            packages.setdefault(re.sub(r"[-_.]+", "-", fields["Name"]).lower(), fields["Version"])
    return Reply({"packages": dict(sorted(packages.items()))})
