"""Let cluster traffic pass other firewalls: Docker, ufw, firewalld, or the administrator's own rules.

A firewall that drops unknown traffic also drops cluster traffic. An accept rule in a knarr table cannot prevent that,
because a packet must pass the chains of all tables. So knarr's tables only mark the packets that may pass
(``marks.py``). Each foreign chain that would drop them gets one rule that accepts marked packets. That rule comes after
the chain's explicit deny rules, and before its default deny.

``plan.py`` decides which rules to add and delete, by evaluating each chain for sample packets (``verdicts.py``).
``kernel.py`` reads, changes and watches the rules; all other modules are pure.
"""
