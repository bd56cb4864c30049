"""The steps of a history, in one file for each subject. ``registry`` lists them all."""
