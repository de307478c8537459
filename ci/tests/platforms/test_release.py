"""`deploy/release` makes all its files, and each one with a binary has the notices."""

import subprocess
import tomllib
import zipfile

from brokers import ROOT

from platforms.debian import run

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def test_one_command_makes_five_files_with_checksums_and_notices(image_store, tmp_path):
    out = tmp_path / "new packages"
    run("unshare", "--mount", ROOT / "deploy/release", out)
    assert run("env", f"--chdir={out}", "sha256sum", "--check", "SHA256SUMS").count(": OK") == 5
    assert len(list(out.iterdir())) == 6

    [tarball] = out.glob(f"ottla-{VERSION}-*-linux-gnu.tar.gz")
    notices = run("tar", "-xOf", tarball, "--wildcards", "*/NOTICES")
    for holder in ("Tokio Contributors", "Daan Leijen", "Meta Platforms", "Jason Miller", "The Rust Project Developers"):
        assert holder in notices

    [wheel] = out.glob(f"ottla-{VERSION}-*.whl")
    assert zipfile.Path(wheel, f"ottla-{VERSION}.dist-info/licenses/NOTICES").read_text("utf-8") == notices

    [package] = out.glob(f"ottla_{VERSION}_*.deb")
    run("dpkg-deb", "--extract", package, tmp_path / "deb")
    assert (tmp_path / "deb/usr/share/doc/ottla/copyright").read_text().endswith(notices)

    [image] = out.glob(f"ottla-{VERSION}-image-*.tar")
    run("buildah", "rmi", "--all")
    container = run("buildah", "from", "--quiet", f"docker-archive:{image}").strip()
    inside = ["unshare", "--mount", "--net", "buildah", "run", container, "--"]
    assert run(*inside, "ottla", "--version").startswith(f"ottla {VERSION}")
    assert run(*inside, "cat", "/usr/share/doc/ottla/NOTICES") == notices

    commit = run("tar", "-xOf", out / f"ottla-{VERSION}-source.tar.gz", f"ottla-{VERSION}/src/version/archived-commit")
    run("git", "-C", ROOT, "merge-base", "--is-ancestor", commit.strip(), "HEAD")

    again = subprocess.run([ROOT / "deploy/release", out], check=False, capture_output=True, text=True)
    assert again.returncode == 1 and "not empty" in again.stderr


def test_another_program_is_not_packaged(tmp_path, monkeypatch):
    monkeypatch.setenv("OTTLA", "/bin/true")
    done = subprocess.run([ROOT / "deploy/dist", tmp_path], check=False, capture_output=True, text=True)
    assert done.returncode == 1 and f"no binary of Ottla {VERSION}" in done.stderr
