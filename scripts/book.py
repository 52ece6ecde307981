"""Builds the manual with mdBook, and checks each link of the result. scripts/manual runs it.

The pages link to files outside docs/, so that they also work in a view of the repository. The book therefore has the
layout of the repository, with the chapters of docs/SUMMARY.md and the files that they link to.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parent.parent
SUMMARY = Path("docs/SUMMARY.md")
LINK = re.compile(r"(?<=\]\()[^)#:\s]+(?=[)#])")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def stage(source: Path) -> None:
    summary = (ROOT / SUMMARY).read_text()
    chapters = [resolve(SUMMARY, link) for link in LINK.findall(summary)]
    linked = {resolve(page, link) for page in chapters for link in LINK.findall((ROOT / page).read_text())}
    for path in {*chapters, *(it for it in linked if it.suffix != ".md" and (ROOT / it).is_file())}:
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / path, source / path)
    (source / "SUMMARY.md").write_text(LINK.sub(lambda link: str(resolve(SUMMARY, link[0])), summary))
    # mdBook shows the table of contents beside each page, and writes it to toc.html.
    guide = source / "docs/README.md"
    guide.write_text(guide.read_text().replace("(SUMMARY.md)", "(../toc.html)"))


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if value and name == "id")
        self.links.update(value for name, value in attrs if value and name in ("href", "src"))


def broken_links(book: Path) -> list[str]:
    pages = {path: Page(path) for path in book.rglob("*.html")}
    broken = []
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            target = resolve(path, unquote(url.path)) if url.path else path
            has_anchor = not url.fragment or (target in pages and unquote(url.fragment) in pages[target].anchors)
            if not url.scheme and not (target.is_relative_to(book) and target.is_file() and has_anchor):
                broken.append(f"{path.relative_to(book)}: {link}")
    return sorted(broken)


def main(book: Path) -> int:
    with tempfile.TemporaryDirectory() as directory:
        shutil.copyfile(ROOT / "docs/book.toml", Path(directory, "book.toml"))
        stage(Path(directory, "src"))
        command = ["mdbook", "build", directory, "--dest-dir", str(book)]
        built = subprocess.run(
            command, check=False, env={**os.environ, "MDBOOK_LOG": "warn"}, stderr=subprocess.PIPE, text=True
        )
    # A warning is about text that would be lost, such as a word in angle brackets.
    problems = built.stderr.splitlines() + [f"broken link in {it}" for it in broken_links(book)]
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else built.returncode


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
