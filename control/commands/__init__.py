"""Logic of ctl's commands. It runs in ctl against any cluster, or in the apiserver with a loopback client."""
