"""Entry points that the supervisors of earlier releases run until ``ctl upgrade`` replaces them."""
