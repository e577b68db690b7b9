#!/usr/bin/env bash
# `cargo xtask test` uses this script as rustdoc, to skip the crates whose doc comments have only `text` blocks.
# Selecting the other crates with `--package` would resolve different features and compile their dependencies again.
if [[ " $* " == *" --test "* && -d ${CARGO_MANIFEST_DIR:-/nonexistent}/src ]]; then
    # Every second fence closes a block.
    grep -rhE --include='*.rs' '^[[:space:]]*//[/!] *`{3}' "$CARGO_MANIFEST_DIR/src" |
        awk 'NR % 2 && !/`text$/ { found = 1 } END { exit !found }' || exit 0
fi
exec rustdoc "$@"
