"""The environment variables of `kvd`: `KVD_DATA_DIR` for `--data-dir`, and so on."""

import os
import re
from argparse import SUPPRESS, Action, ArgumentTypeError, Namespace
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

from _sunrpc_stdlib.cmdline import OneLineErrorParser, did_you_mean, flag
from _sunrpc_stdlib.cmdline.variables import read_variable
from kvstore.kvd.config import KVD_PREFIX

_OPTION: Final = re.compile(r"(--[a-z-]+)(?:/--[a-z-]+)?")
"""An option in an error message. `argparse` adds its second name after a slash."""

_LINK: Final = re.compile(r"\w+_(SERVICE_(HOST|PORT\w*)=|PORT(_\d+_\w+=|=(tcp|udp|sctp)://))")
"""The beginning of a `NAME=VALUE` that Kubernetes sets for a service called `kvd` or `kvd-...`."""

_LINK_IGNORED: Final = (
    "ignored, because Kubernetes sets this for a service; set the variable yourself, or use "
    "--http-port"
)


class EnvironmentParser(OneLineErrorParser):
    """A parser that reads the options that the command line lacks from the environment.

    After `parse_with_environment`, `variables` maps those options to the names of their variables,
    and `warnings` has a message for each variable that was probably meant to have an effect.
    """

    variables: Mapping[str, str] = {}
    warnings: tuple[str, ...] = ()

    def parse_with_environment(self, arguments: Sequence[str] | None) -> Namespace:
        """Parse the command line and the environment. Exit with code 2 on a usage error."""
        # This leaves out --help and --version.
        actions = [action for action in self.arguments() if action.default != SUPPRESS]
        self._add_flag_values(actions)
        # With None in place of the defaults, only the options on the command line get a value.
        args = self.parse_args(arguments, Namespace(**{action.dest: None for action in actions}))
        explicit = {name: value for name, value in vars(args).items() if value is not None}
        options = {
            _variable(option): action for action in actions for option in action.option_strings
        }
        words: list[str] = []
        variables: dict[str, str] = {}
        uses_etcd = "engine" in explicit or "KVD_ENGINE" in os.environ
        for name, value in sorted(os.environ.items()):
            # The image sets KVD_DATA_DIR for all nodes, even for those that store nothing.
            if not name.startswith(KVD_PREFIX) or (uses_etcd and name == "KVD_DATA_DIR"):
                continue
            action = options.get(name)
            if _LINK.match(f"{name}={value}"):
                # A service `kvd-http` replaces the value that the image has set.
                if name == "KVD_HTTP_PORT" and "http_port" not in explicit:
                    self.warnings += (f"{name}={value}: {_LINK_IGNORED}",)
            elif action is None:
                self.warnings += (f"unknown variable {name} is ignored{self._hint(name, options)}",)
            elif action.dest not in explicit and (values := self._values(action, name)):
                words += [f"{action.option_strings[0]}={value}" for value in values]
                variables[action.option_strings[0]] = name
        self.variables = variables
        return Namespace(**vars(self.parse_args(words)) | explicit)

    def _add_flag_values(self, actions: Sequence[Action]) -> None:
        """Accept `--FLAG=true` and `--FLAG=false`, so that the command line can turn a flag off."""
        for action in actions:
            for text in ("true", "false") if action.nargs == 0 else ():
                option = f"{action.option_strings[0]}={text}"
                self.add_argument(
                    option,
                    action=f"store_{text}",
                    dest=action.dest,
                    default=SUPPRESS,
                    help=SUPPRESS,
                )

    def _values(self, action: Action, name: str) -> list[str]:
        """Return the values for `action` in the variable `name`."""
        try:
            if (value := read_variable(name)) and action.nargs == 0:
                return ["true" if flag(name, value) else "false"]
        except ArgumentTypeError as error:
            self.error(str(error))
        if not value:
            # By accident, this would turn TLS off, or start an empty cluster.
            if action.metavar in {"FILE", "DIR"} or action.dest in {"peers", "engine"}:
                self.error(f"{name} is empty; give it a value, or unset it")
            return [""] if action.dest == "password" else []  # which the option rejects
        return [word.strip() for word in value.split(",")] if action.dest == "listen" else [value]

    def _hint(self, name: str, options: Mapping[str, Action]) -> str:
        """Return what to write instead of the unknown variable `name`, or ""."""
        for option, hint in self.replacements.items():
            if _variable(option) == name:
                return "; " + _OPTION.sub(lambda match: _variable(match[1]), hint)
        # Compare without the prefix, with which all names are similar.
        names = [option.removeprefix(KVD_PREFIX).lower() for option in options]
        hint = did_you_mean(name.removeprefix(KVD_PREFIX), names)
        return re.sub(r"\w+(?=\?)", lambda match: _variable(match[0]), hint)

    def error(self, message: str) -> NoReturn:
        """Print what is wrong, with variables in place of the options that they set, and exit."""
        super().error(_OPTION.sub(lambda match: self.variables.get(match[1], match[0]), message))


def name_variable(message: str, variables: Mapping[str, str]) -> str:
    """Replace the option at the beginning of an error message, if one of `variables` has set it."""
    match = _OPTION.match(message)
    return variables.get(match[1], match[0]) + message[match.end() :] if match else message


def _variable(option: str) -> str:
    return KVD_PREFIX + option.removeprefix("--").replace("-", "_").upper()
