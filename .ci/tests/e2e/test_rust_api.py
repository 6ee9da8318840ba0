"""The API comparison of `.ci/semver` finds breaking changes, and only those."""

import json
import os
import runpy
import subprocess
from pathlib import Path

import pytest

TOOL = runpy.run_path(str(Path(__file__).parents[2] / "rust_api.py"))


def document(folder, source, base=""):
    """The API of a crate `app` and of its dependency `base`."""
    folder.mkdir()
    crates = [{"package": it, "crate": it, "features": []} for it in ("base", "app")]
    (folder / "crates.json").write_text(json.dumps(crates))
    (folder / "base.rs").write_text(base)
    (folder / "app.rs").write_text(source)
    common = "--edition 2024 --crate-type lib --cap-lints allow"
    rustdoc = f"rustdoc {common} -Zunstable-options -w json --document-hidden-items -o ."
    for line in [
        f"rustc {common} --emit metadata base.rs",
        f"{rustdoc} base.rs",
        f"{rustdoc} --extern base=libbase.rmeta app.rs",
    ]:
        environment = os.environ | {"RUSTC_BOOTSTRAP": "1"}
        subprocess.run(line.split(), cwd=folder, env=environment, check=True)
    return TOOL["Api"](folder)


# A module's name, its old and new source, and the changes that must be found.
CASES = [
    ("a", "pub fn f() {}", "", ["app::a::f: removed"]),
    ("b", "pub fn f(_: u8) {}", "pub fn f(_: i8) {}", ["app::b::f: changed to fn(i8) -> ()"]),
    (
        "c",
        "pub struct S { pub x: u8 }",
        "pub struct S { pub x: i8 }",
        ["app::c::S::x: changed to i8"],
    ),
    ("d", "pub struct S {}", "pub struct S { pub x: u8 }", ["app::d::S::x: added"]),
    ("e", "pub struct S {}", "pub struct S { x: u8 }", ["app::e::S as a literal: removed"]),
    ("f", "pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }", ["app::f::E::B: added"]),
    ("g", "pub enum E {}", "#[non_exhaustive] pub enum E {}", ["app::g::E: no longer exhaustive"]),
    (
        "h",
        "pub trait T { fn f(&self) {} }",
        "pub trait T { fn f(&self); }",
        ["app::h::T::f: added"],
    ),
    ("i", "#[derive(Clone)] pub struct S;", "pub struct S;", ["impl Clone for app::i::S: removed"]),
    (
        "j",
        "pub struct S(u8);",
        "pub struct S(std::sync::MutexGuard<'static, u8>);",
        ["impl Send for app::j::S: removed"],
    ),
    ("k", "pub struct S; impl S { pub fn f() {} }", "pub struct S;", ["app::k::S::f: removed"]),
    ("l", "pub struct S { x: u8 }", "pub struct S { pub x: i8, pub y: u8 }", []),
    ("m", "#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }", []),
    ("n", "#[doc(hidden)] pub fn f() {}", "", []),
    ("o", "pub fn f(old: u8) {}", "type N = u8; #[doc(hidden)] pub fn f(new: N) {}", []),
    ("p", "mod private { pub fn f() {} } pub use private::*;", "", ["app::p::f: removed"]),
    ("q", "pub enum E { A }", "pub enum E { A = 1 }", ["app::q::E::A as a number: changed to 1"]),
    ("r", "#[repr(C)] pub struct S(u8);", "pub struct S(u8);", ["app::r::S in memory: removed"]),
]


@pytest.fixture(scope="module")
def found(tmp_path_factory):
    folder = tmp_path_factory.mktemp("api")
    old, new = ("".join(f"pub mod {it[0]} {{ {it[side]} }}" for it in CASES) for side in (1, 2))
    return TOOL["breaks"](document(folder / "old", old), document(folder / "new", new))


@pytest.mark.parametrize(("module", "expected"), [(it[0], it[3]) for it in CASES])
def test_a_change_is_found_if_it_breaks_programs(found, module, expected):
    assert [it for it in found if f"app::{module}::" in it] == expected


def test_an_item_is_followed_into_another_crate(tmp_path):
    items = "pub struct S { pub x: u8 } pub fn f(_: S) {}"
    old = document(tmp_path / "old", f"pub mod m {{ {items} }}")
    moved = "#[doc(hidden)] pub use base as m;"
    assert TOOL["breaks"](old, document(tmp_path / "same", moved, items)) == set()
    changed = document(tmp_path / "changed", moved, items.replace("u8", "i8"))
    assert TOOL["breaks"](old, changed) == {"app::m::S::x: changed to i8"}


def test_only_structs_in_an_open_module_may_gain_fields(tmp_path):
    old = document(tmp_path / "old", "pub mod m { pub struct S {} pub enum E {} }")
    new = document(tmp_path / "new", "pub mod m { pub struct S { pub x: u8 } pub enum E { A } }")
    assert TOOL["breaks"](old, new, ["app::m"]) == {"app::m::E::A: added"}


def test_a_listed_break_excuses_only_itself_and_must_occur():
    known = [{"releases": ["1"], "changes": ["E::A: added"]}]
    assert TOOL["judge"]("1", {"E::A: added"}, known) == []
    assert TOOL["judge"]("1", {"E::A: added", "E::B: added"}, known) == ["breaks 1: E::B: added"]
    assert TOOL["judge"]("2", {"E::A: added"}, known) == ["breaks 2: E::A: added"]
    assert TOOL["judge"]("1", set(), known) == ["listed for 1, but not found: E::A: added"]
