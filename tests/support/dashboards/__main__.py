"""Draw the dashboards that a drill has saved: `python -m tests.support.dashboards FILE.json...` writes FILE.png.

It needs npm and Chromium, and installs about 500 MB of packages in build/dashboards.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from playwright.sync_api import sync_playwright

from tests.support.source import ROOT

BUILD = ROOT / "build" / "dashboards"
PACKAGES = ("@grafana/ui@11.6", "@grafana/data@11.6", "react@18", "react-dom@18", "esbuild@0.25")
PAGE = """<!doctype html><meta charset="utf-8"><link rel="stylesheet" href="draw.css"><div id="root"></div>
<script>process = {env: {}}</script><script src="draw.js"></script>"""


def bundle():
    BUILD.mkdir(parents=True, exist_ok=True)
    (BUILD / "index.html").write_text(PAGE)
    esbuild = BUILD / "node_modules/.bin/esbuild"
    if not esbuild.exists():
        subprocess.run(["npm", "install", "--prefix", BUILD, "--no-audit", "--legacy-peer-deps", *PACKAGES], check=True)
    source = shutil.copy(Path(__file__).with_name("draw.jsx"), BUILD)
    options = [
        "--bundle",
        "--minify",
        "--external:monaco-editor",
        "--define:global=window",
        "--log-level=error",
        f"--outdir={BUILD}",
    ]
    # Grafana imports this CommonJS package's default export in a way that esbuild does not resolve.
    shim = BUILD / "scrollbars.cjs"
    shim.write_text('module.exports = require("./node_modules/react-custom-scrollbars-2").default')
    subprocess.run([esbuild, source, f"--alias:react-custom-scrollbars-2={shim}", *options], check=True)


def draw(page, path):
    page.evaluate("saved => draw(saved)", json.loads(path.read_text()))
    page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    page.screenshot(path=path.with_suffix(".png"), full_page=True)


if __name__ == "__main__":
    bundle()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1600, "height": 300}, locale="en-US")
        page.set_default_timeout(120_000)
        page.on("pageerror", print)
        page.goto((BUILD / "index.html").as_uri())
        for name in sys.argv[1:]:
            draw(page, Path(name))
