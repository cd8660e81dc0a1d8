"""Calls in the user's SQL text that depend on the session, or by which the server decides how to run a query."""

from __future__ import annotations

import re

from ._context import Context
from ._errors import UnsupportedError
from ._syntax import Node, list_functions


def bind_calls(context: Context, tree: Node) -> None:
    """Replaces the calls of registered UDFs by those of the engine's functions, and gives random numbers a seed."""
    for call in list(tree.find("call")):
        udf = context.udfs.get(call.names[0])
        if udf is None:
            # With a seed, every action sees the same values.
            if call.names[0] in list_functions("seeded") and not call.child().children():
                call.child().insert(str(context.choose_seed(call.names[0])))
            continue
        arguments = call.child("arguments")
        if arguments.children("distinct"):
            raise UnsupportedError(f"DISTINCT in a call of the UDF `{udf.name}`", "remove the duplicates first")
        clauses = call.parts[call.parts.index(arguments) + 1 :]
        values: list[Node | str] = []
        for at, value in enumerate(arguments.children()):
            values += [", ", f"'_{at}', " if udf.is_aggregate else "", next(value.find("expression"))]
        if udf.is_aggregate:
            packed = Node("arguments", [], ["(named_struct(", *values[1:], "))"])
            values = [", ", Node("call", ["collect_list"], ["collect_list", packed, *clauses])]
            clauses = []
        call.names = [udf.declare([value.names[0] for value in arguments.children("named_argument")])]
        call.parts = [call.names[0], Node("arguments", [], ["(0", *values, ")"]), *clauses]


def restore_call_names(context: Context, name: str) -> str:
    """Reverses `bind_calls` in a generated column name. The seeds of `choose_seed` count up from 2**40."""
    for udf in context.udfs.values() if "udf_" in name else ():
        name = re.sub(rf"{udf.declare()}\(0(, )?", "\0", name).replace("\0", f"{udf.name}(")
    return re.sub(r"\b(randn?)\(109951\d{7}\)", r"\1()", name)


def has_call(tree: Node, kind: str) -> bool:
    """Returns whether a tree calls a function of a kind without a window."""
    return any(call.names[0] in list_functions(kind) and not call.children("window") for call in tree.find("call"))
