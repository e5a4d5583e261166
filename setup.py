"""The packages to install, and what the package index shows. pyproject.toml has all other settings.

Links make some directories importable under other names. On Windows, git may write text files
instead of links, so a build there takes the directories themselves.
"""

import re
import sys
from pathlib import Path

from setuptools import find_namespace_packages, setup
from setuptools.command.sdist import sdist

if sys.version_info < (3, 11):  # noqa: UP036 - pip runs this file before it checks the version
    sys.exit(f"sunrpc-kv needs Python 3.11 or later, but {sys.executable} is older")

import tomllib

LINKS = {
    "kvstore.cli.completion": "deploy/completion",
    "rpcgen_py.interfaces": "interfaces",
    "sunrpc_calc": "calc",  # the name `calc` could hide a user's own package
}

packages = find_namespace_packages(include=["ipc_suite*", "kvstore*", "rpcgen_py*", "sunrpc_calc*"])
# Without this entry, commands of an editable install start 20 ms later.
directories = {"": "."}
for name, directory in LINKS.items():
    if not Path(*name.split(".")).is_dir():
        directories[name] = directory
        packages += [name, *(f"{name}.{each}" for each in find_namespace_packages(directory))]


def describe_package() -> str:
    """Return the README for the package index, which has neither this directory nor its pages."""
    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
    text = Path("README.md").read_text(encoding="utf-8")
    text = re.sub(r"(pip install '?)\.\.", rf"\1{project['name']}", text)
    if address := project.get("urls", {}).get("Source"):
        release = f"v{project['version']}"
        text = text.replace('src="docs/', f'src="{address}/raw/{release}/docs/')
        text = re.sub(r"\]\((?!https?:|#)", f"]({address}/blob/{release}/", text)
    return text


class SourceArchive(sdist):
    """The source archive, which has all that `make` needs."""

    def make_distribution(self) -> None:
        """Add the files that no package contains."""
        for name in ("*.md", "*.yaml", ".dockerignore", "Dockerfile", "Makefile"):
            self.filelist.include(name)
        for name in (".ci", "benchmarks", "calc", "docs", "interfaces", "tests", "typings"):
            self.filelist.graft(name)
        self.filelist.graft("examples")
        self.filelist.global_exclude("*.py[co]")
        super().make_distribution()


setup(
    packages=packages,
    package_dir=directories,
    long_description=describe_package(),
    long_description_content_type="text/markdown",
    cmdclass={"sdist": SourceArchive},
)
