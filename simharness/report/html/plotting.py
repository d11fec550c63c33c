"""Gives the Plotly figures in the systems' HTML reports a common style, and embeds them in a page.

Plotly is an optional dependency and is imported lazily. Call `require_plotly` first for a helpful error.
"""

from typing import Any, Final

from simharness.support.errors import OperationalError
from simharness.support.safe_repr import without_controls

INK: Final = "#1f2933"
BLUE: Final = "#2563a8"
ORANGE: Final = "#c2571a"
GREEN: Final = "#2f855a"
RED: Final = "#c53030"
GRID: Final = "#e4e7eb"
PALETTE: Final = (BLUE, ORANGE, GREEN, "#8a4f9e", "#b7791f", "#4a5568", RED, "#2c7a7b")


def require_plotly() -> None:
    """Check that Plotly is installed.

    Raises:
        OperationalError: If the extra `report` is not installed.
    """
    try:
        import plotly  # noqa: F401, PLC0415  # optional, and slow to import
    except ImportError:
        message = (
            "the report needs plotly, which is not installed: pip install 'simharness[report]' "
            "(in a clone: pip install -e '.[report]'), or leave it out with --no-html"
        )
        raise OperationalError(message) from None


def plotly_script() -> str:
    """Return the source of Plotly's script, to embed it in the page."""
    from plotly.offline import get_plotlyjs  # noqa: PLC0415  # optional, and slow to import

    source: str = get_plotlyjs()
    return source


def apply_style(figure: Any, height: int) -> Any:
    """Apply the common style to a figure; return it."""
    figure.update_layout(
        template="none",
        height=height,
        margin={"l": 56, "r": 12, "t": 24, "b": 44},
        font={"family": "system-ui, sans-serif", "size": 12, "color": INK},
        legend={"orientation": "h", "yanchor": "bottom", "y": 1.03, "x": 0, "font": {"size": 11}},
        paper_bgcolor="rgba(0,0,0,0)",
        plot_bgcolor="rgba(0,0,0,0)",
    )
    figure.update_xaxes(gridcolor=GRID, zeroline=False, linecolor=GRID)
    figure.update_yaxes(gridcolor=GRID, zeroline=False, linecolor=GRID)
    return figure


def figure(height: int = 360) -> Any:
    """Return an empty figure."""
    from plotly.graph_objects import Figure  # noqa: PLC0415  # optional, and slow to import

    return apply_style(Figure(), height)


def html(figure: Any, div_id: str) -> str:
    """Return a figure as markup. The fixed element id `div_id` makes the output the same every time."""
    text: str = figure.to_html(
        full_html=False, include_plotlyjs=False, div_id=div_id, config={"responsive": True, "displayModeBar": False}
    )
    return without_controls(text)  # this does not change the figure, because JSON decodes the escapes
