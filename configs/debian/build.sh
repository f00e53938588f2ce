#!/bin/sh
# Builds target/debian/flotilla_VERSION_ARCH.deb. Needs `cargo install cargo-deb` and Debian's dpkg-dev.
#
#   configs/debian/build.sh [PROFILE]     # release, unless another is named
#   configs/debian/build.sh guided        # the faster release of bench/profile-guided.sh
#   configs/debian/build.sh ./PROGRAM     # a program that is built already: any path with a slash
#
# The package's maintainer is whoever builds it: DEBFULLNAME and DEBEMAIL, or else the local user.
set -eu
case ${1:-} in
    */*) built=$(realpath -e "$1") ;;
    *) built= ;;
esac
maintainer="${DEBFULLNAME:-$(id -un)} <${DEBEMAIL:-$(id -un)@localhost}>"
cd "$(dirname "$0")/../.."

profile=${1:-release}
case $profile in
    dev) folder=debug ;;
    guided | */*) profile=release folder=release ;;
    *) folder=$profile ;;
esac
flotilla=${CARGO_TARGET_DIR:-target}/$folder/flotilla
if [ "${1:-}" = guided ]; then
    bench/profile-guided.sh
    install -D "${CARGO_TARGET_DIR:-target}/profile-guided/flotilla" "$flotilla"
elif [ -n "$built" ]; then
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    if [ "$("$built" -V)" != "flotilla $version" ]; then
        echo "$built is not flotilla $version: build it from this checkout" >&2
        exit 1
    fi
    test_code=$(.ci/test-code "$built")
    if [ -n "$test_code" ]; then
        echo "$built was built for tests, with code that breaks guarantees: build it with cargo build --release" >&2
        exit 1
    fi
    cmp -s "$built" "$flotilla" || install -D "$built" "$flotilla"
else
    cargo build --locked --profile "$profile" --features s3
fi

# engine/Cargo.toml takes these from there.
out=$(dirname "$flotilla")/package
rm -rf "$out"
mkdir -p "$out/man"
configs/debian/settings.sh > "$out/flotilla.toml"
"$flotilla" man --out "$out/man"
gzip -9n "$out"/man/*.1
for shell in bash zsh fish; do
    "$flotilla" completions "$shell" > "$out/flotilla.$shell"
done
gzip -9n > "$out/changelog.Debian.gz" <<END
flotilla ($("$flotilla" -V | cut -d ' ' -f 2)-1) unstable; urgency=medium

  * See changelog.gz.

 -- $maintainer  $(date -R)
END

# The program keeps its symbols, so that backtraces name functions.
cargo deb --package flotilla --profile "$profile" --no-build --no-strip --maintainer "$maintainer"
