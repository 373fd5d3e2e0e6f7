"""The consensus core: pure, synchronous and deterministic. It uses no clock, disk, network or random numbers.

The caller (the "shell") owns one ``Node``. It calls ``tick``, passes received messages to ``step``, makes requests
(``propose``, ``propose_conf_change``, ``read_index``, ``transfer_leadership``), and processes what ``ready`` returns
in the order given in ``node.py``. Each file imports only from those to its left::

    types, errors ← quorum ← confchange ← message, progress, log, read ← core ← follower, candidate, leader ← node

Starting a cluster
    Every initial member writes ``confchange.bootstrap(voters)`` to its log and starts from that. A member that joins
    later starts with an empty log and learns the membership from the leader's log or a snapshot. Member ids are never
    reused.
Restarting
    ``Node(config, RaftLog.recover(applied, entries, hard_state.commit), hard_state, conf_state)``. ``applied`` is the
    index and term of the last entry in the state machine, and ``conf_state`` is the membership stored with it (None if
    nothing is applied). After a crash between installing a snapshot and saving the log, the first ``Ready.log_start``
    invalidates the entries on disk.
What must be stored
    ``HardState``; entries with index, term, kind and data; the state machine with its index, term and ``ConfState``,
    written atomically.
Sending
    Send ``Ready.messages`` and ``take_messages()`` at once, and ``Ready.promises`` after the save. The transport may
    lose, delay, reorder and duplicate messages, except that it must not duplicate ``MsgProp``. Report messages known to
    be lost with ``report_unreachable``. A forwarded ``MsgProp`` or ``MsgReadIndex`` keeps the id of the original
    sender in ``sender``.
Snapshots
    ``Config.snapshot`` returns a snapshot that the shell can send; it must reach at least the last entry that
    ``log.compact`` dropped. On ``MsgSnap`` the sending shell streams the data to ``to`` and then calls
    ``report_snapshot``. The receiving shell stores the data and steps the message. It installs the snapshot if
    ``Ready.snapshot`` asks for it, and discards it otherwise: its log was already further.
Reads
    Call ``read_index(context)``, and serve the read once ``ReadState.index`` is applied. All reads between two calls of
    ``ready`` or ``take_messages`` share one round of heartbeats.
Membership changes
    Call ``propose_conf_change(ConfChange((Change(ADD_LEARNER, id),), context=...))``. Every member that applies the
    entry calls ``apply_conf_change`` and stores the returned ``ConfState`` with it. A change of several voters goes
    through a joint configuration, which the leader leaves by itself (Transition.AUTO). ``progress[id].match`` shows how
    much of the log a member has.
Errors
    ``NoLeader``, ``ProposalDropped`` (a TooManyRequests), ``ConfChangeRefused`` and ``BadLeaderTransferee`` (both
    FailedPrecondition) are for the caller to handle. ``InvariantBroken`` means a bug, or a disk that lost data it had
    confirmed: stop the process.
"""
