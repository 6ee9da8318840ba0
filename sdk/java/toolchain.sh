# shellcheck shell=bash
# Puts a JDK and Maven on PATH, from conda-forge if either is missing.

if ! command -v mvn >/dev/null || ! command -v javac >/dev/null; then
  java_prefix=${TRINE_CACHE:-$HOME/.cache/trine}/java
  [ -x "$java_prefix/bin/mvn" ] || micromamba create -qy -p "$java_prefix" -c conda-forge openjdk=17 maven >&2
  export JAVA_HOME=$java_prefix/lib/jvm
  PATH=$java_prefix/bin:$PATH
fi
# Maven's runs are too short for the optimizing compiler to pay off.
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"
