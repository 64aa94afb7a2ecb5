"""The suite `applications` can read docs/guides/works-with.md. It runs only before a release."""

import ast

from tests.conformance.applications import guide


def test_each_section_is_a_recipe_with_the_address_that_the_suite_replaces():
    recipes = guide.recipes()
    assert [name for name, recipe in recipes.items() if recipe.exactly_once] == ["debezium", "flink", "quix-streams"]
    assert len(recipes) == guide.PAGE.read_text().count("\n## ") - 1
    for recipe in recipes.values():
        moved = recipe.with_texts({"127.0.0.1:9092": "node:1"})
        assert "node:1" in str(moved.files) and "9092" not in str(moved)
        for name, text in recipe.files.items():
            if name.endswith(".py"):
                ast.parse(text)
