#!/usr/bin/env bash
# Runs a command that is silent for long. In a terminal, a spinner turns at the cursor meanwhile.
[ -t 2 ] || exec "$@"

while kill -0 $$ 2>/dev/null; do
  for frame in '|' / - \\; do
    printf '%s\b' "$frame" >&2
    sleep 0.5
  done
done &
spinner=$!
disown
trap 'kill $spinner 2>/dev/null; printf " \b" >&2' EXIT
"$@"
