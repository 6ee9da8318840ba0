# shellcheck shell=bash disable=SC2034
# Sourced by build and lint. Installs package.json's tools outside the checkout, and sets:
#   here     this directory
#   tsc      the TypeScript compiler
#   c_flags  the options for the addon, except the directory of trine.h

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
tools=${TRINE_CACHE:-$HOME/.cache/trine}/node-tools
if ! cmp -s "$here/package.json" "$tools/installed.json"; then
  install -D -m 644 "$here/package.json" "$tools/package.json"
  npm install --prefix "$tools" --include=dev --ignore-scripts --no-audit --no-fund >&2
  cp "$here/package.json" "$tools/installed.json"
fi
PATH=$tools/node_modules/.bin:$PATH
tsc=(tsc --typeRoots "$tools/node_modules/@types")
c_flags=(-std=gnu11 -O2 -fno-strict-aliasing -fvisibility=hidden -pthread
  -Wall -Wextra -Wno-unused-parameter -isystem "$tools/node_modules/node-api-headers/include")
