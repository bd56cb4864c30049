"""The functions of binary strings and bit strings, hashes, and encodings such as base64."""
