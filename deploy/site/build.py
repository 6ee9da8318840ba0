#!/usr/bin/env python3
"""Builds the manual as a site, with a reference of all commands. Needs mdBook 0.5."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code comes first, so that it is skipped.
LINK = re.compile(r"```.*?```|`[^`\n]*`|(?<=\]\()(?!\w+:)([^)#\s]+)", re.DOTALL)


def helps(*words: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """The help of a command and of all its subcommands."""
    # The help shows the values of variables.
    env = {"PATH": os.environ["PATH"]}
    text = subprocess.check_output([words[0], "help", *words[1:]], env=env, text=True)
    yield words, re.sub(r"^Global options:\n( .*\n|\n)*", "", text, flags=re.MULTILINE)
    listing = re.split(r"\n(?:Arguments|Options):\n", text.partition("Usage:")[2])[0]
    for name in re.findall(r"^  (?!help )([a-z][a-z0-9-]*)  ", listing, re.MULTILINE):
        yield from helps(*words, name)


def write_commands(source: Path) -> str:
    """Writes a page for each top-level command, and returns their lines in the contents."""
    (source / "commands").mkdir()
    pages: dict[tuple[str, ...], str] = {}
    for words, text in (*helps("trine"), *helps("trine-portal")):
        page = words[:2]
        heading = "##" if page in pages else "#"
        pages[page] = f"{pages.get(page, '')}{heading} {' '.join(words)}\n\n```text\n{text}```\n\n"
    contents = ""
    for page, text in sorted(pages.items()):
        name = f"commands/{'-'.join(page)}.md"
        (source / name).write_text(text, "utf-8")
        contents += f"{'  ' * len(page)}- [{' '.join(page)}]({name})\n"
    return contents


def write_pages(source: Path) -> None:
    """Copies the pages, and the files of the repository that they link to."""
    summary = DOCS / "SUMMARY.md"
    pages = {(DOCS / it).resolve() for it in LINK.findall(summary.read_text("utf-8")) if it}
    if missing := set(DOCS.rglob("*.md")) - pages - {summary}:
        sys.exit(f"add these pages to {summary}: {', '.join(map(str, missing))}")

    def destination(file: Path) -> Path:
        if file.is_relative_to(DOCS):
            path = source / file.relative_to(DOCS)
        else:
            # With this ending, a browser shows the file. Some servers hide names with a dot first.
            name = str(file.relative_to(ROOT)).lstrip(".")
            path = (
                source / "source" / (name if file in pages else name.removesuffix(".md") + ".txt")
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    for page in pages | {summary}:

        def relink(link: re.Match[str], page: Path = page) -> str:
            if not link[1]:
                return link[0]
            file = (page.parent / link[1]).resolve()
            if not file.is_file():
                sys.exit(f"{page} links to {link[1]}, which is not a file")
            target = source / "toc.html" if file == summary else destination(file)
            if file not in pages | {summary}:
                shutil.copyfile(file, target)
            return os.path.relpath(target, destination(page).parent)

        destination(page).write_text(LINK.sub(relink, page.read_text("utf-8")), "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a new directory, or a site to replace")
    out = parser.parse_args().out.resolve()
    # mdBook empties the directory.
    if any(out.glob("*")) and not (out / "commands/trine.html").exists():
        parser.error(f"{out} has other files; name a new directory")
    for program in ("mdbook", "trine", "trine-portal"):
        if not shutil.which(program):
            parser.error(f"{program} is not on PATH")
    with tempfile.TemporaryDirectory() as book:
        shutil.copytree(Path(__file__).parent, book, dirs_exist_ok=True)
        source = Path(book) / "src"
        write_pages(source)
        summary, parent = source / "SUMMARY.md", "(reference/cli.md)\n"
        contents = summary.read_text("utf-8").replace(parent, parent + write_commands(source))
        summary.write_text(contents, "utf-8")
        built = subprocess.run(["mdbook", "build", book, "-d", out], capture_output=True, text=True)
    # A warning can mean that text was taken for an HTML tag, and is not shown.
    if built.returncode or "WARN" in built.stderr:
        sys.exit(built.stderr)
    print(out / "index.html")


if __name__ == "__main__":
    main()
