"""A model-based test of the credentials of machines: certificates, agent tokens, leaf certificates and join tokens."""
