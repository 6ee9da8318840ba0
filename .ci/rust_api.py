"""Compares the public API of the workspace's crates with that of releases, from rustdoc JSON.

    rust_api.py KNOWN-BREAKS.toml CURRENT-FOLDER VERSION=FOLDER...

`.ci/semver` writes the folders. An item is identified by its public paths, so it may move to
another crate behind a re-export. A hidden item of a release is not compared, but a hidden item of
this checkout counts as present. Signatures must stay the same, even if a change is compatible.
"""

import gc
import json
import sys
from dataclasses import dataclass
from pathlib import Path

import tomllib

# Users cannot name these on stable Rust.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}
TYPES = {"struct", "enum", "union", "type_alias"}
VALUES = {"function", "constant", "static"}


def only(tagged):
    """The tag and the contents of a serialized enum."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


class Item:
    """An item in the crate that defines it."""

    def __init__(self, crate, data):
        self.crate, self.name = crate, data["name"]
        self.kind, self.inner = only(data["inner"])
        self.is_public = data["visibility"] == "public"
        self.is_hidden = {"other": "#[doc(hidden)]"} in data["attrs"]
        self.is_open = "non_exhaustive" in data["attrs"]
        self.layouts = [it["repr"] for it in data["attrs"] if only(it)[0] == "repr"]

    def children(self, ids):
        return [self.crate.items[it] for it in ids if it in self.crate.items]

    @property
    def namespace(self):
        return "value" if self.kind in VALUES else "macro" if "macro" in self.kind else "type"


class Crate:
    def __init__(self, document):
        self.items = {int(id): Item(self, data) for id, data in document["index"].items()}
        self.paths = {int(id): entry for id, entry in document["paths"].items()}
        self.root = self.items[document["root"]]


class Api:
    """The crates of one version."""

    def __init__(self, folder):
        self.packages = json.loads((folder / "crates.json").read_text())
        self.crates = {
            it["crate"]: Crate(json.loads((folder / f"{it['crate']}.json").read_text()))
            for it in self.packages
        }
        self.definitions = {
            (entry["kind"], *entry["path"]): crate.items[id]
            for crate in self.crates.values()
            for id, entry in crate.paths.items()
            if entry["crate_id"] == 0 and id in crate.items
        }

    def find(self, crate, id):
        """The item behind an id, or `None` if a dependency defines it."""
        entry = crate.paths.get(id)
        if entry and entry["crate_id"] != 0:
            return self.definitions.get((entry["kind"], *entry["path"]))
        return crate.items.get(id)

    def exports(self, module, globbed=()):
        """Each name and namespace in a module, with its item and whether it is hidden there.

        A dependency's item is only its name.
        """
        named, from_globs = {}, {}
        for item in module.children(module.inner.get("items") or module.inner.get("variants", [])):
            if item.kind == "use":
                target = self.find(item.crate, item.inner["id"])
                if not target:
                    name = f"{item.inner['source']}::*" if item.inner["is_glob"] else None
                    foreign = foreign_name(item.crate, item.inner["id"], item.inner["source"])
                    named[name or item.inner["name"], "foreign"] = (foreign, item.is_hidden)
                elif not item.inner["is_glob"]:
                    hidden = item.is_hidden or target.is_hidden
                    named[item.inner["name"], target.namespace] = (target, hidden)
                elif target not in globbed:
                    for key, (it, hidden) in self.exports(target, (*globbed, target)).items():
                        from_globs[key] = (it, hidden or item.is_hidden)
            elif item.name and (item.is_public or item.kind == "variant"):
                named[item.name, item.namespace] = (item, item.is_hidden)
        return from_globs | named

    def unalias(self, item):
        """The type behind an alias that only renames a type of the workspace."""
        while isinstance(item, Item) and item.kind == "type_alias":
            path = item.inner["type"].get("resolved_path")
            target = path and not arguments(path) and self.find(item.crate, path["id"])
            if not target:
                break
            item = target
        return item


def arguments(path):
    return ((path.get("args") or {}).get("angle_bracketed") or {}).get("args", [])


def foreign_name(crate, id, written):
    """Leaves out the modules, which a dependency may rearrange behind its public paths."""
    path = crate.paths[id]["path"] if id in crate.paths else written.split("::")
    return path[-1] if path[0] in ("core", "alloc", "std") else f"{path[0]}::{path[-1]}"


@dataclass
class Writer:
    """Writes types so that the same type has the same text in both versions."""

    api: Api
    crate: Crate
    # The public path of each item that both versions have.
    labels: dict
    # What `Self` and the parameters of an alias stand for.
    bound: dict

    def binding(self, crate, bound):
        return Writer(self.api, crate, self.labels, bound)

    def join(self, write, values, separator=", "):
        return separator.join(write(it) for it in values)

    def type(self, value):
        kind, it = only(value or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic":
                return self.bound.get(it, it)
            case "primitive":
                return it
            case "tuple":
                return f"({self.join(self.type, it)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = [self.path(poly["trait"]) for poly in it["traits"]]
                return "dyn " + " + ".join(sorted(filter(None, [*traits, it["lifetime"]])))
            case "function_pointer":
                return self.signature(it)
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}"
        raise NotImplementedError(f"a type of kind {kind}")

    def path(self, path):
        item = self.api.find(self.crate, path["id"])
        if item and item.kind == "type_alias":
            parameters = item.inner["generics"]["params"]
            inside = self.binding(item.crate, {})
            for it in parameters:
                if default := only(it["kind"])[1].get("default"):
                    inside.bound[it["name"]] = inside.type(default)
            types = [it["name"] for it in parameters if "lifetime" not in it["kind"]]
            given = [self.argument(it) for it in arguments(path) if "lifetime" not in it]
            inside.bound.update(zip(types, given, strict=False))
            return inside.type(item.inner["type"])
        if item:
            name = self.labels.get(item, item.name)
        else:
            name = foreign_name(self.crate, path["id"], path["path"])
        kind, it = only(path["args"] or "none")
        if kind == "parenthesized":
            return f"{name}({self.join(self.type, it['inputs'])}) -> {self.type(it['output'])}"
        words = [self.argument(it) for it in arguments(path)]
        words += [self.constraint(it) for it in (it or {}).get("constraints", [])]
        words = [it for it in words if it != "'_"]
        return f"{name}<{', '.join(words)}>" if words else name

    def argument(self, value):
        kind, it = only(value)
        return self.type(it) if kind == "type" else it["expr"] if kind == "const" else it or "_"

    def constraint(self, value):
        kind, it = only(value["binding"])
        text = self.bounds(it) if kind == "constraint" else self.type(it["type"])
        return f"{value['name']} = {text}"

    def bounds(self, bounds):
        def write(kind, it):
            if kind == "trait_bound":
                return "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
            return it if kind == "outlives" else f"use<{self.join(lambda p: only(p)[1], it)}>"

        return " + ".join(sorted(write(*only(it)) for it in bounds))

    def generics(self, generics):
        """The parameters, and then all bounds, wherever they are written."""
        names, clauses = [], []
        for parameter in generics["params"]:
            kind, it = only(parameter["kind"])
            if not it.get("is_synthetic"):
                names.append(parameter["name"])
                if kind == "type" and it["bounds"]:
                    clauses.append(f"{parameter['name']}: {self.bounds(it['bounds'])}")
        for kind, it in map(only, generics["where_predicates"]):
            if kind == "bound_predicate":
                clauses.append(f"{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return f"<{'; '.join([', '.join(names), *sorted(clauses)])}>" if names or clauses else ""

    def signature(self, function):
        header, signature = function["header"], function["sig"]
        words = [it for it in ("async", "unsafe") if header[f"is_{it}"]]
        generics = self.generics(function["generics"]) if "generics" in function else ""
        inputs = self.join(
            lambda it: "self: " * (it[0] == "self") + self.type(it[1]), signature["inputs"]
        )
        return " ".join([*words, f"fn{generics}({inputs}) -> {self.type(signature['output'])}"])


class Facts:
    """What programs can rely on in one item."""

    def __init__(self, item, path, writer, with_hidden):
        self.writer, self.with_hidden = writer, with_hidden
        # The description of the item and of each member, by path.
        self.members = {}
        # The fields, variants or required methods of whatever a program may list completely.
        self.closed = {}
        self.add(item, path)

    def visible(self, items):
        return [it for it in items if self.with_hidden or not it.is_hidden]

    def add(self, item, path):
        inner, write = item.inner, self.writer
        match item.kind:
            case "function":
                self.members[path] = write.signature(inner)
                if inner["header"]["is_const"]:
                    self.members[f"{path} in constants"] = ""
            case "struct_field":
                self.members[path] = write.type(inner)
            case "constant" | "static" | "assoc_const" | "type_alias" | "assoc_type":
                self.members[path] = f"{item.kind} {write.type(inner['type'])}"
            case "struct" | "variant":
                generics = write.generics(inner["generics"]) if item.kind == "struct" else ""
                self.members[path] = item.kind + generics
                self.add_fields(item, path)
            case "enum":
                self.members[path] = "enum" + write.generics(inner["generics"])
                variants = item.children(inner["variants"])
                if not item.is_open:
                    self.closed[path] = [it.name for it in variants]
                for variant in self.visible(variants):
                    self.add(variant, f"{path}::{variant.name}")
                self.add_discriminants(variants, path)
            case "trait":
                generics, bounds = write.generics(inner["generics"]), write.bounds(inner["bounds"])
                self.members[path] = f"{'unsafe ' * inner['is_unsafe']}trait{generics}: {bounds}"
                if inner["is_dyn_compatible"]:
                    self.members[f"dyn {path}"] = ""
                members = item.children(inner["items"])
                self.closed[path] = [it.name for it in members if is_required(it)]
                for member in self.visible(members):
                    self.add(member, f"{path}::{member.name}")
            case _:
                self.members[path] = item.kind
        if item.layouts:
            self.members[f"{path} in memory"] = json.dumps(item.layouts)
        if item.kind in TYPES or item.kind == "trait":
            for block in item.children(inner.get("impls") or inner.get("implementations", [])):
                self.add_impl(block, path)

    def add_discriminants(self, variants, path):
        """Only an enum without fields can be cast to a number."""
        if any(it.inner["kind"] != "plain" or it.is_open for it in variants):
            return
        number = -1
        for variant in variants:
            written = variant.inner["discriminant"]
            number = int(written["value"]) if written else number + 1
            if self.visible([variant]):
                self.members[f"{path}::{variant.name} as a number"] = str(number)

    def add_fields(self, item, path):
        shape, it = only(item.inner["kind"])
        ids = it["fields"] if isinstance(it, dict) else it or []
        has_private = None in ids or isinstance(it, dict) and it["has_stripped_fields"]
        fields = item.children(ids)
        if not item.is_open and not has_private:
            self.closed[path] = [field.name for field in fields]
            self.members[f"{path} as a literal"] = "named" if isinstance(it, dict) else shape
        for field in self.visible(fields):
            self.add(field, f"{path}::{field.name}")

    def add_impl(self, block, path):
        inner, outer = block.inner, self.writer
        if inner["blanket_impl"] or inner["is_negative"] or not self.visible([block]):
            return
        owner = outer.type(inner["for"])
        self.writer = outer.binding(outer.crate, {"Self": owner})
        members = self.visible(block.children(inner["items"]))
        generics = outer.generics(inner["generics"])
        if not inner["trait"]:
            for member in members:
                self.add(member, f"{owner}::{member.name}")
                self.members[f"{owner}::{member.name}"] += generics and f" in impl{generics}"
        elif (trait := self.writer.path(inner["trait"])) not in UNSTABLE_TRAITS:
            # The compiler's conditions for an auto trait vary with private fields.
            self.members[f"impl {trait} for {owner}"] = "" if inner["is_synthetic"] else generics
            for member in members:
                if member.kind == "assoc_type":
                    self.add(member, f"<{owner} as {trait}>::{member.name}")
        self.writer = outer


def is_required(member):
    default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}
    return not member.inner[default[member.kind]]


def pair_items(old, new):
    """Each documented item of `old` with its path and counterpart, and the paths that are gone."""
    pairs, missing, seen = {}, [], set()
    modules = []
    for name, crate in old.crates.items():
        if name in new.crates:
            modules.append((name, crate.root, new.crates[name].root))
    # Breadth first, so that an item is named by its shortest path in its own crate.
    for path, before, after in modules:
        if (before, after) in seen:
            continue
        seen.add((before, after))
        present = new.exports(after)
        for (name, namespace), (item, is_hidden) in sorted(old.exports(before).items()):
            here = f"{path}::{name}"
            counterpart, _ = present.get((name, namespace), (None, None))
            item, counterpart = old.unalias(item), new.unalias(counterpart)
            if is_hidden:
                continue
            if not counterpart or isinstance(item, str) and item != counterpart:
                missing.append(f"{here}: removed")
            elif isinstance(item, Item) and item.kind == counterpart.kind == "module":
                modules.append((here, item, counterpart))
            elif isinstance(item, Item):
                pairs.setdefault((item, counterpart), []).append(here)
    named = {
        (item, counterpart): min(paths, key=lambda it: not it.startswith(item.crate.root.name))
        for (item, counterpart), paths in pairs.items()
    }
    return named, missing


def breaks(old, new, open_modules=()):
    """One line for each change that can keep a program for `old` from compiling with `new`.

    The structs in `open_modules` may gain public fields.
    """
    pairs, found = pair_items(old, new)
    features = {it["package"]: it["features"] for it in new.packages}
    for it in old.packages:
        if it["package"] not in features:
            found.append(f"crate {it['package']}: removed")
        for feature in set(it["features"]) - set(features.get(it["package"], it["features"])):
            found.append(f"feature {it['package']}/{feature}: removed")

    labels = {after: path for (_, after), path in pairs.items()}
    labels |= {before: labels[after] for before, after in pairs}
    for before, after in pairs:
        path = labels[after]
        was = Facts(before, path, Writer(old, before.crate, labels, {}), with_hidden=False)
        now = Facts(after, path, Writer(new, after.crate, labels, {}), with_hidden=True)
        gone = was.members.keys() - now.members.keys()
        for member, text in was.members.items():
            if member not in gone:
                if now.members[member] != text:
                    found.append(f"{member}: changed to {now.members[member]}")
            elif not any(member.startswith((f"{it}::", f"{it} ")) for it in gone):
                found.append(f"{member}: removed")
        if before.kind == "struct" and path.rpartition("::")[0] in open_modules:
            continue
        for owner, names in was.closed.items():
            if owner in now.closed:
                found += [f"{owner}::{it}: added" for it in now.closed[owner] if it not in names]
            elif was.members[owner].startswith("enum"):
                found.append(f"{owner}: no longer exhaustive")
    return set(found)


def judge(version, found, known):
    """Lines for the breaks that are not listed, and for listed ones that do not occur."""
    entries = [it for it in known if version in it["releases"]]
    listed = {line for entry in entries for line in entry["changes"]}
    problems = [f"breaks {version}: {it}" for it in sorted(found - listed)]
    return problems + [
        f"listed for {version}, but not found: {it}" for it in sorted(listed - found)
    ]


def main(known_file, current, *releases):
    # The documents are millions of objects, which the collector would scan again and again.
    gc.disable()
    settings = tomllib.loads(Path(known_file).read_text())
    known = settings["break"]
    if unexplained := [it["changes"] for it in known if not it.get("reason")]:
        sys.exit(f"{known_file} gives no reason for {unexplained}")
    new, problems = Api(Path(current)), []
    for version, folder in (it.split("=", 1) for it in releases):
        old = Api(Path(folder))
        found = breaks(old, new, settings["open_modules"])
        print(f"{version}: {len(old.crates)} crates, {len(found)} breaking changes")
        problems += judge(version, found, known)
    if problems:
        sys.exit("\n".join([*problems, f"Restore the API, or correct {known_file}."]))


if __name__ == "__main__":
    main(*sys.argv[1:])
