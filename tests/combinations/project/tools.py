def double(number: int) -> int:
    """Double a number.

    Args:
        number: Any number.
    """
    return 2 * number
