"""One stateful test that mixes the features of the whole database, beside a plain model of what it should hold."""
