"""The code blocks of the manual's page on HTTP. `page.py FOLDER` saves its two programs there."""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
PAGE = ROOT / "docs/develop/http.md"


@dataclass(frozen=True)
class Block:
    language: str
    text: str


def blocks() -> list[Block]:
    found = re.findall(r"^```(\w*)\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    return [Block(language, text) for language, text in found]


def only(language: str) -> str:
    (text,) = [block.text for block in blocks() if block.language == language]
    return text


def save_programs(folder: Path) -> None:
    (folder / "shop.go").write_text(only("go"))
    (folder / "shop.mjs").write_text(only("js"))


if __name__ == "__main__":
    save_programs(Path(sys.argv[1]))
