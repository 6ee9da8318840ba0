# shellcheck shell=bash disable=SC2034
# Sourced by sdk/{java,dotnet,node,go}/build [OUTPUT-DIRECTORY]. Sets:
#   out      the output directory, by default target/packages/LANGUAGE
#   version  the package version
#   linux    a prefix that sdk/c/install has filled: TRINE_LINUX, or else a new optimized build
#   windows  the same for x86_64-pc-windows-gnu: TRINE_WINDOWS, or else empty

if [ $# -gt 1 ] || [[ ${1:-} = -* ]]; then
  echo "Usage: $0 [OUTPUT-DIRECTORY]" >&2
  echo 'TRINE_LINUX and TRINE_WINDOWS name prefixes of sdk/c/install to take the libraries from.' >&2
  exit 2
fi

export TRINE_CACHE=${TRINE_CACHE:-$HOME/.cache/trine}
sdk=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
packages=${CARGO_TARGET_DIR:-$sdk/../target}/packages
out=$(realpath -m "${1:-$packages/$(basename "$(realpath "$(dirname "$0")")")}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$sdk/../Cargo.toml")
linux=$(realpath -m "${TRINE_LINUX:-$packages/c}")
windows=${TRINE_WINDOWS:+$(realpath -m "$TRINE_WINDOWS")}

[ "${TRINE_LINUX:-}" ] || "$sdk/c/install" --prefix "$linux" >&2
sbom=share/doc/libtrine/libtrine.cdx.json
for file in "$linux"/{lib/libtrine.so,"$sbom"} ${windows:+"$windows/bin/trine.dll" "$windows/$sbom"}; do
  if [ ! -f "$file" ]; then
    echo "$file is missing: name a prefix of sdk/c/install in TRINE_LINUX or TRINE_WINDOWS" >&2
    exit 1
  fi
done
mkdir -p "$out"

# Copies the bill of materials of each native library.
add_sboms() { # DIRECTORY
  install -D -m 644 "$linux/$sbom" "$1/libtrine-linux.cdx.json"
  [ -z "$windows" ] || install -m 644 "$windows/$sbom" "$1/libtrine-windows.cdx.json"
}
