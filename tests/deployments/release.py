"""The files that `.ci/release` has written."""

import gzip
import re
import shutil
import subprocess
import textwrap
from pathlib import Path


class Release:
    def __init__(self, dist: Path, work: Path) -> None:
        self._dist = dist
        self._work = work
        self.package = self._find("dkv_*_amd64.deb")
        self.chart = self._find("dkv-*.tgz")
        subprocess.run(["dpkg-deb", "--extract", self.package, work / "package"], check=True)
        self.program = work / "package/usr/bin/dkv"

    def _find(self, pattern: str) -> Path:
        found = list(self._dist.glob(pattern))
        if len(found) != 1:
            raise SystemExit(f"{self._dist} must have one file {pattern}, and has {len(found)}: run .ci/release")
        return found[0]

    def image(self, kind: str) -> Path:
        """Returns the image `dkv` or `etcd`. The guest would take minutes to decompress it."""
        target = self._work / f"{kind}-image.tar"
        with gzip.open(self._find(f"{kind}-image-*-amd64.tar.gz")) as packed, target.open("wb") as unpacked:
            shutil.copyfileobj(packed, unpacked)
        return target

    def recipe(self, name: str) -> str:
        """Returns the block that follows `<!-- recipe: NAME -->` in the release's own manual."""
        for page in (self._work / "package/usr/share/doc/dkv/docs/operate").glob("*.md"):
            if found := re.search(rf"<!-- recipe: {name} -->\n *```\w*\n(.*?) *```", page.read_text(), re.DOTALL):
                return textwrap.dedent(found[1])
        raise SystemExit(f"the manual has no recipe {name}")
