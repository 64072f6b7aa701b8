// Calls to the node. The token is kept for this tab only, and is never sent in a URL or a cookie.

const TOKEN = "tidegate.token";

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const setToken = (token) => sessionStorage.setItem(TOKEN, token);
export const clearToken = () => sessionStorage.removeItem(TOKEN);

async function request(path, options = {}) {
  const headers = { ...options.headers };
  if (hasToken()) headers.authorization = `Bearer ${sessionStorage.getItem(TOKEN)}`;
  const response = await fetch(`api/${path}`, { ...options, headers }).catch((cause) => {
    const hint = "Check that it is running, or open the console of another metadata node.";
    throw Object.assign(new Error("The node is unreachable.", { cause }), { hint });
  });
  if (response.ok) return response.json();
  const details = await response.json().catch(() => ({ message: `HTTP status ${response.status}` }));
  throw Object.assign(new Error(), details, { status: response.status });
}

function withQuery(path, parameters = {}) {
  const defined = Object.entries(parameters).filter(([, value]) => value !== undefined);
  return `${path}?${new URLSearchParams(defined)}`;
}

export const get = (path, parameters) => request(withQuery(path, parameters));

export function post(path, body, parameters) {
  const headers = { "content-type": "application/json" };
  return request(withQuery(path, parameters), { method: "POST", headers, body: JSON.stringify(body) });
}
