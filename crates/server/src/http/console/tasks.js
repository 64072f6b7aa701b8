// Buttons that change something, and the notice that tells how that went.

import { post } from "./api.js";
import { failure, html, redraw } from "./elements.js";
import { Component, h } from "./preact.js";

export const tasks = {
  notice: null,
  /** Whether the page is out of date, so that a button may no longer mean what it says. */
  areBlocked: false,
};

function show(notice) {
  tasks.notice = notice;
  redraw();
}

export const noticeBox = () =>
  tasks.notice && html("div", { id: "notice" }, tasks.notice, html("button", { class: "action", click: () => show(null) }, "Close"));

class TaskButton extends Component {
  async run() {
    this.setState({ isBusy: true });
    show(null);
    try {
      const message = await this.props.work();
      if (message) show(html("div", { class: "card confirmation", role: "status" }, message));
    } catch (error) {
      show(failure(error));
    }
    this.setState({ isBusy: false });
    dispatchEvent(new Event("changed"));
  }

  render({ label }, { isBusy }) {
    // The attribute `disabled` would take the keyboard's focus away.
    const isDisabled = Boolean(isBusy) || tasks.areBlocked;
    return html("button", { class: "action", "aria-disabled": isDisabled, click: () => isDisabled || this.run() }, label);
  }
}

/** A button that runs `work`, shows its error or the message that it returns, and then reloads the page's data. */
export const taskButton = (label, work) => h(TaskButton, { key: label, label, work });

/**
 * A button that posts a change. The user must confirm `question`, `check` throws if the response shows that the change
 * had no effect, and `done` is shown otherwise.
 */
export function action(label, path, parameters, body = {}, { question, check, done } = {}) {
  return taskButton(label, async () => {
    if (question && !confirm(question)) return null;
    await post(path, body, parameters).then(check);
    return done;
  });
}
