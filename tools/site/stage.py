"""Copies the documentation into a directory from which Zensical builds the site.

The Markdown files are written for the repository, so the copies differ in four ways:

- A link to a file that is not part of the site, such as a Go file, leads to the repository's web page.
- A pipe in a table's code span loses the backslash that GitHub requires, because Zensical would display it.
- The navigation is read from docs/README.md: a section for each heading, with the links of its list.
- Pages for contributors are left out of the search, so that they do not hide the answers for users.

Zensical checks the remaining links and their anchors.

Usage: stage.py DIRECTORY
"""

import os
import re
import shutil
import sys
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
INDEX = ROOT / "docs/README.md"
LOGO = ROOT / "internal/server/gateway/console/static/icon.svg"
ASSETS = Path(__file__).with_name("assets")
SOURCE_URL = "https://github.com/stavedb/stave/blob/main/"
UNSEARCHED_SECTION = "Contribute"

FENCE = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
LINK_TARGET = re.compile(r"(?:(?<=\]\()|(?<=\]: ))([\w./-]+)(#[\w-]+)?(?=\)|$)", re.MULTILINE)
LINK_REFERENCE = re.compile(r"\]\[([\w-]+)\]")
TABLE_LINE = re.compile(r"^ *\|.*", re.MULTILINE)
CODE_SPAN = re.compile(r"`[^`]+`")
LIST_ITEM = re.compile(r"- \[([^\]]+)\]\(([^)#]+)\)")


def read_sections():
    """Returns {heading: {title: page}}."""
    sections = {}
    for line in INDEX.read_text().splitlines():
        if line.startswith("## "):
            pages = sections.setdefault(line.removeprefix("## "), {})
        item = LIST_ITEM.match(line)
        if item:
            pages[item[1]] = (INDEX.parent / item[2]).resolve()
    return sections


def site_path(page):
    return page.relative_to(ROOT).as_posix()


def unescape_pipes(line):
    return CODE_SPAN.sub(lambda span: span[0].replace("\\|", "|"), line[0])


class Stage:
    def __init__(self, directory, pages):
        self.directory = directory
        self.pages = pages
        self.problems = []

    def write(self, name, data):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)

    def add_page(self, page, is_searched):
        parts = FENCE.split(page.read_text())
        self.check_references(page, "".join(parts[::2]))
        for i in range(0, len(parts), 2):  # the odd parts are code
            parts[i] = LINK_TARGET.sub(lambda link: self.rewrite_link(page, link), parts[i])
            parts[i] = TABLE_LINE.sub(unescape_pipes, parts[i])

        header = "" if is_searched else "---\nsearch:\n  exclude: true\n---\n"
        self.write(site_path(page), (header + "".join(parts)).encode())

    def check_references(self, page, prose):
        # Zensical's unresolved_references check also rejects literal brackets, as in REV[@INCARNATION].
        for name in LINK_REFERENCE.findall(CODE_SPAN.sub("", prose)):
            if f"\n[{name}]: " not in prose:
                self.problems.append(f"{site_path(page)}: the link reference [{name}] is not defined")

    def rewrite_link(self, page, link):
        target = Path(os.path.normpath(page.parent / link[1]))
        if not target.exists():
            self.problems.append(f"{site_path(page)}: the link to {link[1]} is broken")
            return link[0]
        if target in self.pages:
            return link[0]
        if target.suffix in (".gif", ".png", ".svg"):
            self.write(site_path(target), target.read_bytes())
            return link[0]
        return SOURCE_URL + site_path(target) + (link[2] or "")


def write_config(directory, sections):
    config = yaml.safe_load(Path(__file__).with_name("zensical.yml").read_text())
    config["docs_dir"] = "pages"
    config["site_dir"] = "html"
    config["nav"] = [{"Overview": "README.md"}, {"All pages": site_path(INDEX)}]
    for heading, pages in sections.items():
        config["nav"].append({heading: [{title: site_path(page)} for title, page in pages.items()]})
    (directory / "mkdocs.yml").write_text(yaml.safe_dump(config, sort_keys=False))


def main(directory):
    sections = read_sections()
    pages = {ROOT / "README.md", INDEX}
    for section in sections.values():
        pages.update(section.values())
    unsearched = {INDEX, *sections[UNSEARCHED_SECTION].values()}

    shutil.rmtree(directory / "pages", ignore_errors=True)
    stage = Stage(directory / "pages", pages)
    stage.write("assets/logo.svg", LOGO.read_bytes())
    shutil.copytree(ASSETS, stage.directory / "assets", dirs_exist_ok=True)
    for page in sorted(pages):
        stage.add_page(page, is_searched=page not in unsearched)
    write_config(directory, sections)

    if stage.problems:
        sys.exit("\n".join(stage.problems))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: stage.py DIRECTORY")
    main(Path(sys.argv[1]))
