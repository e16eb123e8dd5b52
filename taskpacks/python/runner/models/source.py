"""What the source of a program says about the code that loads its model."""

from __future__ import annotations

import ast
import re
from typing import Dict, Iterable, List, Set

from pytasks._source.statements import DEFINITIONS, FUNCTIONS, run_now, statements

SETTER = re.compile(r"(add|set|update|remove|delete|reset|resize|enable|disable|no|load|unload|merge)_\w+")


class Source:
    def __init__(self, files: Iterable[str]) -> None:
        self.top: List[ast.AST] = []  # what the import runs
        self.definitions: Dict[str, List[ast.AST]] = {}  # the functions and classes of all files, by their bare names
        self.assigned: Set[str] = set()  # the attributes that any code sets
        self.texts: Set[str] = set()
        self.setters: Set[str] = set()  # the methods in any code whose names say that they change their object
        for path in files:
            with open(path, "rb") as file:
                body = list(statements(ast.parse(file.read()).body))
            self.top += [node for statement in body for node in run_now(statement)]
            nodes = [node for statement in body for node in ast.walk(statement)]
            self.texts |= texts_in(nodes)
            self.setters.update(filter(SETTER.fullmatch, names_in(nodes)))
            for node in nodes:
                if isinstance(node, DEFINITIONS):
                    self.definitions.setdefault(node.name, []).append(node)
                elif isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load):
                    self.assigned.add(node.attr)

    def reach(self, functions: Iterable[str]) -> List[ast.AST]:
        """Returns the code that the import and some functions may run. A name stands for all definitions with it."""
        nodes, done = list(self.top), set()
        todo = {*functions, *names_in(nodes)}
        while todo:
            done.add(name := todo.pop())
            more = [node for definition in self.definitions.get(name, ()) for node in ast.walk(definition)]
            nodes += more
            todo |= names_in(more) - done
        return nodes

    def runs(self, functions: Set[str]) -> List[ast.AST]:
        """Returns the definitions of the functions in reach, without the methods that nothing there names."""
        nodes = self.reach(functions)[len(self.top):]
        names = {"__init__", *functions, *names_in(self.top), *names_in(nodes)}
        return [node for node in nodes if isinstance(node, FUNCTIONS) and node.name in names]

    def of_calls(self, loading: Iterable[str]) -> List[ast.AST]:
        """Returns the code of all functions but those that reach has for some, and a plain main."""
        known = set(self.reach(loading))
        return [
            node for found in self.definitions.values() for function in found
            if isinstance(function, FUNCTIONS) and function.body[0] not in known
            and (function.name != "main" or function.decorator_list) for node in ast.walk(function)
        ]


def names_in(nodes: Iterable[ast.AST]) -> Set[str]:
    return {getattr(node, "id", "") or getattr(node, "attr", "") for node in nodes} - {""}


def texts_in(nodes: Iterable[ast.AST]) -> Set[str]:
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
