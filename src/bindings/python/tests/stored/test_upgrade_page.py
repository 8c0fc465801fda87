"""`test_upgrade` needs a build of the latest release, and runs only at night. This part of it runs on each push."""

import upgrade_steps


def test_each_step_on_the_page_on_upgrading_is_followed_by_a_test() -> None:
    assert upgrade_steps.titles() == list(upgrade_steps.STEPS)
