"""The trust stores of the browsers and of the system, and the record of what ``ctl trust`` has added to them."""
