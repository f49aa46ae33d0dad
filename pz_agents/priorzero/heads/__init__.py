"""Policy improvement (`root.mode=improve`): the value head, the advantage head and their trust."""
