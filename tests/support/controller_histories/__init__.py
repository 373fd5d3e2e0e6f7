"""Generated histories that run on knarr's controllers and on kube-controller-manager, whose results are compared.

A history is a sequence of random moves, such as scaling a Deployment or failing a pod. Its seed selects a family, which
creates the first objects and defines the possible moves. Each history has its own namespace, so many can run at once.

| Module | Job |
| --- | --- |
| ``families`` | Defines the moves for each controller. |
| ``history`` | Sends the requests of one history to one control plane. |
| ``mirror`` | Watches the objects of a control plane. |
| ``agents``, ``metrics`` | Act as kubelets, a CSI attacher and a metrics adapter. |
| ``snapshot`` | Removes whatever is random from the objects. |
| ``pulse`` | Measures time by the progress of the controllers. |
| ``comparison`` | Plays a history on both control planes in lockstep. |
| ``planes``, ``manager`` | Start the control planes. |
"""
