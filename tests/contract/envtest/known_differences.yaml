# Where knarr differs from Kubernetes in the comparisons of this directory, and why. A difference that no entry covers
# fails the test, and so does an entry that covers none in a complete run. The first entry that matches applies.
#
#   match:    a regular expression for the line in which the test reports a difference
#   reason:   why the difference exists
#   versions: the versions of Kubernetes that differ, if not all do
#   at_most:  the maximum number of differences, for a broad expression
controllers: []

# test_generated_requests.py reports "ASPECT OPERATION KIND NAME FIELD CHANGE: knarr [...], Kubernetes [...]".
api: []
