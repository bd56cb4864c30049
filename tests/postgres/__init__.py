"""What PostgreSQL has and CrateDB has not, held against PostgreSQL's own answers."""
