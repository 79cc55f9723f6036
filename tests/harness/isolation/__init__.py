"""A checker of transaction isolation in the manner of Jepsen's Elle. It uses only what clients observe.

`run` drives the workloads through the sessions of `client`, which record a `history`, while `nemeses` disturb the cluster.
Each of the `workloads` then checks its part of the history, and `verdict` adds the rules for errors and progress.
"""
