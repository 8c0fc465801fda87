"""Prints the list of a new release: a use of each item that `cargo doc -p ordain --no-deps` shows and no list has.

    python3 tests/released/list.py target/doc/ordain > /tmp/list && mv /tmp/list tests/released/COMMIT.txt

Empty braces mean that the library promises nothing new.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path


def uses(page: Path, module: list[str]) -> Iterator[str]:
    """Yields a statement for the page's item, and for each of its own members."""
    html = page.read_text()
    if 'http-equiv="refresh"' in html or page.name == "all.html":
        return
    if page.name == "index.html":
        if len(module) > 1:
            yield f"{{ use {'::'.join(module)}; }}"
        for name in re.findall(r'id="reexport\.(\w+)"', html):
            yield f"{{ use {'::'.join([*module, name])}; }}"
        return
    kind, name = page.stem.split(".")
    path = "::".join([*module, name])
    yield f"{{ use {path}; }}"
    own = re.split(r'id="(?:deref-methods|trait-implementations|synthetic-implementations)', html)[0]
    declaration = own.split('class="rust item-decl"')[1].split("</pre>")[0]
    # What is generic cannot be named without its types.
    if kind == "trait" or re.search(rf"{name}&lt;(?!'\w+&gt;)", declaration):
        return
    is_closed = len(module) == 1 and not re.search(r"non_exhaustive|private fields|variants omitted", declaration)
    if fields := re.findall(r'id="structfield\.([a-z]\w*)"', own):
        patterns = [f"r#{field}: _" for field in fields] + ([] if is_closed else [".."])
        yield f"let _ = |it| {{ let {path} {{ {', '.join(patterns)} }} = it; }};"
    if variants := re.findall(r'id="variant\.(\w+)"', own):
        patterns = [f"{path}::{variant} {{ .. }}" for variant in variants] + ([] if is_closed else ["_"])
        yield f"let _ = |it| match it {{ {' | '.join(patterns)} => () }};"
    for member, header in re.findall(r'id="(?:method|associatedconstant)\.(\w+)".*?<h4(.*?)</h4>', own, re.DOTALL):
        parameters = header.split("-&gt;")[0]
        if "impl " not in parameters and not re.search(r"</a>&lt;(?!'\w+&gt;\()", parameters.split("(")[0] + "("):
            yield f"let _ = {path}::{member};"


def main() -> None:
    root = Path(sys.argv[1])
    known = {line for file in Path(__file__).parent.glob("*.txt") for line in file.read_text().splitlines()}
    found = (
        use
        for page in sorted(root.rglob("*.html"))
        for use in uses(page, ["ordain", *page.relative_to(root).parent.parts])
    )
    print("// Uses the items that the documentation of this release showed, except those in another list.")
    print("{", *(use for use in found if use not in known), "}", sep="\n")


if __name__ == "__main__":
    main()
