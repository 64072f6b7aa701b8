"""Built on Debian 12, the binary needs only libraries and symbols that Amazon Linux 2023 and RHEL 9 have."""

import re
import subprocess

import pytest

pytestmark = pytest.mark.core
# The newest symbol versions on both systems, by auditwheel's policy manylinux_2_34, and then on Debian 12.
NEWEST = {
    "GLIBC": ((2, 34), (2, 36)),
    "GCC": ((11, 0), (12, 0, 0)),
    "ZLIB": ((1, 2, 9), (1, 2, 12)),
}
# That policy allows all of these but OpenSSL, which only an unoptimized build takes from the system.
LIBRARIES = r"(ld-linux.*|lib(c|m|dl|pthread|rt|util|gcc_s|z|ssl|crypto))\.so\.\d+"


def readelf(option, program):
    return subprocess.check_output(["readelf", "--wide", option, program], text=True)


def versioned_imports(program):
    return re.findall(r" UND (\w+@\w+_[\d.]+)", readelf("--dyn-syms", program))


def is_too_new(symbol):
    """A linker takes the newest version of a symbol, so one that Debian 12 lacks comes from the build machine."""
    family, _, version = symbol.partition("@")[2].rpartition("_")
    if family not in NEWEST:
        return False
    available, on_debian = NEWEST[family]
    return available < tuple(map(int, version.split("."))) <= on_debian


def test_the_binary_needs_no_newer_symbols(binary):
    symbols = versioned_imports(binary)
    assert any(symbol.startswith("malloc@GLIBC_") for symbol in symbols)
    assert list(filter(is_too_new, symbols)) == []


def test_the_binary_needs_no_other_libraries(binary):
    needed = re.findall(r"\(NEEDED\).*\[(.*)\]", readelf("--dynamic", binary))
    assert "libc.so.6" in needed
    assert [name for name in needed if not re.fullmatch(LIBRARIES, name)] == []


def test_only_a_version_between_the_two_systems_is_too_new():
    too_new = ["hypot@GLIBC_2.35", "arc4random@GLIBC_2.36", "__extendhfsf2@GCC_12.0.0", "crc32_combine_op@ZLIB_1.2.12"]
    others = ["realpath@GLIBC_2.3", "pipe2@GLIBC_2.9", "dlopen@GLIBC_2.34", "fmod@GLIBC_2.38", "SSL_new@OPENSSL_3.0.0"]
    assert list(filter(is_too_new, too_new + others)) == too_new
