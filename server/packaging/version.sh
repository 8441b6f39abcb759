# Sourced by the build scripts: sets `version` and `commit` to what "$binaries/cairn" --version reports.
version_output=$("$binaries/cairn" --version)
version=$(sed -n 's/^Cairn Version: //p' <<<"$version_output")
commit=$(sed -n 's/^Git SHA: //p' <<<"$version_output")
if [ -z "$version" ] || [ -z "$commit" ]; then
    echo "$binaries/cairn --version does not report a version and a commit" >&2
    exit 1
fi
