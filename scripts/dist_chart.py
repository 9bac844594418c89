"""The Helm chart of a release. `helm package` would put the time into it."""

import pathlib
import re
import sys
from collections.abc import Mapping

from dist_files import files_below, gzipped, tar_of


def packaged_chart(folder: pathlib.Path, digests: Mapping[str, str]) -> bytes:
    """The chart's archive. `digests` has the digest of the image for each section of values.yaml that gets one."""
    files = dict(files_below(folder))
    values = files["values.yaml"].decode()
    for section, digest in digests.items():
        values, count = re.subn(rf'(?m)^({section}:\n(?:  .*\n)*?  digest: )""$', rf"\g<1>{digest}", values)
        if count != 1:
            sys.exit(f"dist: the chart's values.yaml has no empty {section}.digest")
    files["values.yaml"] = values.encode()
    return gzipped(tar_of({f"{folder.name}/{name}": data for name, data in files.items()}))
