"""Debian's kernels, each with an initial file system. They are fetched once, and kept below the target directory."""

import hashlib
import lzma
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from brokers import TARGET

HERE = Path(__file__).resolve().parent
CACHE: Path = TARGET / "ci/machines"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
COMMAND_SECONDS_MAX = 1200

FILE_SYSTEMS = ["ext4", "xfs", "btrfs"]
DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
# File systems ask for their checksum only at run time, so it is none of their dependencies. The programs are on ext4.
BASE_MODULES = ["virtio_pci", "virtio_blk", "virtio_console", "crc32c_generic", "ext4"]
# All guests have the same busybox, so that their commands take the same flags.
BUSYBOX_SUITE = "bookworm"


@dataclass(frozen=True)
class Kernel:
    version: str
    suite: str
    flavour: str
    architecture: str
    page_kib: int = 4

    def __str__(self) -> str:
        return f"Linux {self.version} for {self.architecture} with pages of {self.page_kib} KiB"


@dataclass(frozen=True)
class BootFiles:
    image: Path
    initrd: Path


def output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.check_output(command, cwd=cwd, text=True, timeout=COMMAND_SECONDS_MAX)


class Archive:
    """A suite of this machine's Debian mirror. apt keeps its state in `home`, and changes nothing of the machine."""

    def __init__(self, home: Path, suite: str, architecture: str) -> None:
        self.home = home
        for folder in ("lists/partial", "archives/partial", "no-sources"):
            (home / folder).mkdir(parents=True)
        (home / "status").touch()

        main_archive = ["Origin: Debian", "Label: Debian"]
        mirrors = output("apt-get", "indextargets", "--format", "$(REPO_URI)", *main_archive).split()
        mirror = mirrors[0] if mirrors else "http://deb.debian.org/debian"
        (home / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror} {suite} main\n")

        settings = {
            "Dir::Etc::SourceList": home / "sources.list",
            "Dir::Etc::SourceParts": home / "no-sources",
            "Dir::State::Lists": home / "lists",
            "Dir::State::Status": home / "status",
            "Dir::Cache": home,
            "APT::Architecture": DEBIAN_ARCHITECTURES[architecture],
            "APT::Architectures": DEBIAN_ARCHITECTURES[architecture],
            # The user `_apt` cannot enter a temporary directory.
            "APT::Sandbox::User": "root",
            "Acquire::Retries": 3,
        }
        self.options = [f"--option={name}={value}" for name, value in settings.items()]
        output("apt-get", "-qq", *self.options, "update", "--error-on=any")

    def kernel_package(self, flavour: str) -> str:
        """The package of a flavour is empty, and depends on that of the newest version."""
        dependencies = output("apt-cache", *self.options, "depends", f"linux-image-{flavour}")
        package: str = re.findall(r": (linux-image-\d\S+)", dependencies)[0]
        return package

    def unpack(self, package: str) -> Path:
        output("apt-get", "-qq", *self.options, "download", package, cwd=self.home)
        [file] = self.home.glob(f"{package}_*.deb")
        output("dpkg-deb", "--extract", file, self.home / package)
        return self.home / package


def fetch_busybox(architecture: str) -> Path:
    program = CACHE / f"busybox-{architecture}"
    if not program.exists():
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            files = Archive(Path(work), BUSYBOX_SUITE, architecture).unpack("busybox-static")
            (files / "bin/busybox").rename(program)
    return program


def copy_modules(unpacked: Path, to: Path) -> None:
    """Copies the modules that guests need, with a list for each file system that has the order of their loading."""
    available = {file.name.partition(".")[0].replace("-", "_"): file for file in unpacked.rglob("*.ko*")}

    def add(name: str, order: list[str]) -> None:
        # A module without a file is built into the kernel.
        if name in order or name not in available:
            return

        content = available[name].read_bytes()
        if available[name].suffix == ".xz":
            content = lzma.decompress(content)
        (to / f"{name}.ko").write_bytes(content)

        for dependency in re.findall(rb"\0depends=([^\0]*)", content)[0].decode().split(","):
            add(dependency.replace("-", "_"), order)
        order.append(name)

    to.mkdir(parents=True)
    for file_system in FILE_SYSTEMS:
        order: list[str] = []
        for name in [*BASE_MODULES, file_system]:
            add(name, order)
        (to / f"order-{file_system}").write_text("\n".join(order))


def fetch_kernel(kernel: Kernel) -> Path:
    """Returns a folder with `image` and `modules`."""
    recipe = hashlib.sha256(repr([BASE_MODULES, FILE_SYSTEMS]).encode()).hexdigest()[:8]
    folder = CACHE / f"{kernel.suite}-{kernel.flavour}-{recipe}"
    if folder.exists():
        return folder

    print(f"fetching {kernel}")
    with tempfile.TemporaryDirectory(dir=CACHE) as work:
        archive = Archive(Path(work), kernel.suite, kernel.architecture)
        unpacked = archive.unpack(archive.kernel_package(kernel.flavour))

        kept = Path(work, "kept")
        copy_modules(unpacked, kept / "modules")
        [image] = unpacked.glob("boot/vmlinuz-*")
        image.rename(kept / "image")
        kept.rename(folder)
    return folder


def boot_files(kernel: Kernel, work: Path) -> BootFiles:
    """Makes the initial file system in `work`, unless it is there."""
    CACHE.mkdir(parents=True, exist_ok=True)
    fetched = fetch_kernel(kernel)
    files = BootFiles(fetched / "image", work / f"{fetched.name}.cpio")
    if files.initrd.exists():
        return files

    with tempfile.TemporaryDirectory(dir=work) as folder:
        root = Path(folder)
        shutil.copytree(fetched / "modules", root / "modules")
        (root / "bin").mkdir()
        shutil.copy(fetch_busybox(kernel.architecture), root / "bin/busybox")
        shutil.copy(HERE / "relay", root / "bin")
        shutil.copy(HERE / "init", root)

        names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
        command = ["cpio", "--quiet", "--create", "--format=newc", "-O", str(files.initrd)]
        subprocess.run(command, input=names, cwd=root, text=True, check=True)
    return files
