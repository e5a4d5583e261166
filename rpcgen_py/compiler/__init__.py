"""The `.x` compiler, with one package for each phase.

    source ── syntax ──► syntax trees ── semantics ──► ir ── codegen ──► Python module

`frontend` runs the first two phases, and is all that tools need if they only read an interface.

Its contract:

1. The same input gives the same bytes, on every machine and under every hash seed.
2. Every problem is a `Diagnostic` with file, line and column; several are reported in one run.
3. It never imports the runtime: generated modules do.
"""
