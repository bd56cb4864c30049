"""Opens connections to systems outside the cluster: web servers, object stores and other databases.

Start with ``access_policy``, which decides which addresses a user's statement may reach. ``http_client`` and
``database_client`` connect to those addresses, and ``store_proxy`` applies the policy to the object store library.
"""
