"""Builds the page of settings from their declarations."""

from cratepy.server.cli.commands.settings_list import all_settings, format_setting
from tests.reference.markdown import GENERATED_NOTICE, format_list, format_paragraph

INTRODUCTION = (
    "This page describes every setting that has an effect. `cratepy config` prints the same list, and also the "
    "settings of CrateDB that are accepted without effect. A time has the unit `ms`, `s`, `m`, `h` or `d`, and an "
    "interval `ms`, `s`, `min` or `h`. A size has the unit `b`, `kb`, `mb` or `gb`, and a share is a percentage or a "
    "size."
)
#: How to change the settings of each scope.
SCOPES = {
    "node": (
        "Give these when a node starts, as `cratepy start -C name=value` or in the file that `--config` names. "
        "The [pages on operations](../README.md#operations) explain most of them."
    ),
    "cluster": 'Change these with `SET GLOBAL PERSISTENT "name" = value`. `sys.cluster` shows their current values.',
    "table": 'Give these in `CREATE TABLE … WITH ("name" = value)`, or change them with `ALTER TABLE … SET (…)`.',
    "session": 'Change these with `SET "name" = value`, or give a user other defaults with `ALTER USER … SET (…)`.',
}


def build_page():
    parts = [f"{GENERATED_NOTICE}# Settings\n", format_paragraph(INTRODUCTION)]
    for scope, usage in SCOPES.items():
        settings = [setting for setting in all_settings() if setting.scope == scope and setting.has_effect]
        parts += [
            f"## {scope.capitalize()} settings\n",
            format_paragraph(usage),
            format_list(map(_describe, settings)),
        ]
    return "\n".join(parts)


def _describe(setting):
    _, name, kind, default, _, description = format_setting(setting)
    details = f"{kind}; default `{default}`" if default else kind
    return f"`{name}` ({details}): {description.removesuffix('.')}."
