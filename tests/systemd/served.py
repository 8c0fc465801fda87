"""Runs the `ordain load --json` command in the arguments, and fails unless the cluster serves it.

Every request must be ordered, or refused by flow control, whose share depends on the host. The benchmark `bounds`
judges that share.
"""

import json
import subprocess
import sys

report = json.loads(subprocess.run(sys.argv[1:], stdout=subprocess.PIPE, check=True).stdout)
shed = sum(report["refused"].get(reason, 0) for reason in ("overloaded", "held_back"))
if report["ordered"] == 0 or report["ordered"] + shed != report["offered"]:
    sys.exit(f"{report['ordered']} of {report['offered']} were ordered, and these were refused: {report['refused']}")
