"""Detection of recursive and deeply nested types.

The analysis uses a graph with an edge from each definition to every type that it refers to.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.ir import named_types
from rpcgen_py.compiler.source import Position

MAX_DEPTH: Final = 100
"""Maximum nesting depth of types, not counting recursion.

Generated code, and the tools that read it, need a call for each level. The deepest known interface
has 15 levels.
"""

type _Key = tuple[str, str]
type _Graph = dict[_Key, tuple[_Key, ...]]
type _Positions = Mapping[tuple[str, ...], Position]


class Graph:
    """The dependency graph of a unit's types.

    `components` are the strongly connected components: sets of mutually recursive types. Each
    component comes after those that it depends on.
    """

    def __init__(self, index: Mapping[_Key, ir.Definition]) -> None:
        self.index = index
        self.edges: _Graph = {
            key: tuple((ref.module, ref.name) for ref in named_types(definition))
            for key, definition in index.items()
        }
        search = _Search(self.edges)
        for root in self.edges:
            search.visit(root)
        self.components = search.components

    def is_recursive(self, component: list[_Key]) -> bool:
        """Return whether the types of a component contain themselves."""
        return len(component) > 1 or component[0] in self.edges[component[0]]


class _Search:
    """A search for strongly connected components, with an iterative form of Tarjan's algorithm."""

    def __init__(self, edges: _Graph) -> None:
        self.edges = edges
        self.components: list[list[_Key]] = []
        self._number: dict[_Key, int] = {}  # depth-first discovery order
        self._low: dict[_Key, int] = {}  # lowlink: the lowest reachable number in `_open`
        self._open: dict[_Key, None] = {}  # visited, but not in a component yet
        self._path: list[tuple[_Key, Iterator[_Key]]] = []  # nodes with their unvisited targets

    def visit(self, root: _Key) -> None:
        """Find all components that can be reached from `root`."""
        if root not in self._number:
            self._enter(root)
        while self._path:
            key, targets = self._path[-1]
            target = next(targets, None)
            if target is None:
                self._leave(key)
            elif target in self._open:
                self._low[key] = min(self._low[key], self._number[target])
            elif target in self.edges and target not in self._number:
                self._enter(target)

    def _enter(self, key: _Key) -> None:
        self._number[key] = self._low[key] = len(self._number)
        self._open[key] = None
        self._path.append((key, iter(self.edges[key])))

    def _leave(self, key: _Key) -> None:
        self._path.pop()
        if self._path:
            parent, _ = self._path[-1]
            self._low[parent] = min(self._low[parent], self._low[key])
        if self._low[key] == self._number[key]:
            component: list[_Key] = []
            while not component or component[-1] != key:
                last_key, _ = self._open.popitem()
                component.append(last_key)
            self.components.append(component)


def mark_recursive_types(graph: Graph) -> dict[_Key, ir.Definition]:
    """Return all definitions, with `recursive` set on those that contain themselves."""
    recursive = {
        key for component in graph.components if graph.is_recursive(component) for key in component
    }
    return {
        key: replace(definition, recursive=True)
        if key in recursive and isinstance(definition, ir.Struct | ir.Union | ir.Typedef)
        else definition
        for key, definition in graph.index.items()
    }


def report_infinite(graph: Graph, positions: _Positions, report: Report) -> None:
    """Report the types that have no finite value, since each value contains another one."""
    # Types that are missing because of other errors count as finite.
    finite = {target for targets in graph.edges.values() for target in targets} - graph.edges.keys()
    for component in graph.components:
        has_changed = True
        while has_changed:
            new = [
                key
                for key in component
                if key not in finite and _is_finite(graph.index[key], finite)
            ]
            finite.update(new)
            has_changed = bool(new)
        for key in component:
            if key not in finite and graph.is_recursive(component):
                _, name = key
                message = (
                    f"'{name}' always contains another '{name}'; to end the recursion, "
                    "use a pointer ('*'), a '<>' array, or a union with another arm"
                )
                report.add(positions[key], message)
        if (
            graph.is_recursive(component)
            and finite.issuperset(component)
            and all(isinstance(graph.index[key], ir.Typedef) for key in component)
        ):
            key = min(component, key=lambda key: positions[key].offset)
            _, name = key
            message = f"'{name}' is defined in terms of itself; recursion needs a struct"
            report.add(positions[key], message)
        finite.update(component)  # avoid cascading errors in types that contain these


def _is_finite(definition: ir.Definition, finite: set[_Key]) -> bool:
    """Return whether a type has a finite value, given that the types in `finite` do."""
    match definition:
        case ir.Struct() | ir.Typedef():
            return all(_is_finite_type(type_, finite) for type_ in ir.types_in(definition))
        case ir.Union(all_arms=arms):
            return not arms or any(
                arm.field is None or _is_finite_type(arm.field.type, finite) for arm in arms
            )
        case _:
            return True


def _is_finite_type(type_: ir.Type, finite: set[_Key]) -> bool:
    while isinstance(type_, ir.FixedArray):
        if type_.size == 0:
            return True
        type_ = type_.element
    return not isinstance(type_, ir.Ref) or (type_.module, type_.name) in finite


def report_too_deep(graph: Graph, positions: _Positions, report: Report) -> None:
    """Report types that are nested more than `MAX_DEPTH` deep."""
    depth: dict[_Key, int] = {}
    for component in graph.components:
        targets = {target for key in component for target in graph.edges[key]}
        max_depth = max((depth.get(target, 0) for target in targets), default=0)
        depth.update(dict.fromkeys(component, max_depth + 1))
        if max_depth == MAX_DEPTH:  # report only the first type that exceeds the limit
            key = min(component, key=lambda key: positions[key].offset)
            _, name = key
            message = f"'{name}' has types nested more than {MAX_DEPTH} deep"
            report.add(positions[key], message)
