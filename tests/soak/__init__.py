"""The life of one cluster by the steps of the manual, while real programs work and nodes are killed."""
