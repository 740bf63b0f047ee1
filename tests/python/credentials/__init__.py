"""A model-based test of machine credentials: certificates, agent tokens, leaf certificates and join tokens."""
