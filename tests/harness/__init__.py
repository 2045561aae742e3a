"""Clusters of real processes for pytest tests, in either mode.

`local.local_cluster` starts nodes on loopback. `installed.InstalledCluster` installs them on the hosts of a `lab.Lab`,
as the Operations guide does. Both are a `cluster.Cluster`.
"""

MODES = ("lww", "strong")
