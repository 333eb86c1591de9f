"""A process that joins a service and serves the shards that it is given.

`core` decides without IO. `session` connects it to the mesh, `callbacks` to the listener and `claims` to requests.
`runner` joins, rejoins and leaves. `member` holds the public classes.
"""
